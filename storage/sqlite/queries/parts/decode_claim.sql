-- Decodes the base32 message id and claim token in params. The position is bits 56 to 119 of the id,
-- and the token is returned in hexadecimal. A wrong length, prefix or character yields no row. The
-- checksums are not verified.
position_bits (n, v) AS (
    SELECT 11, (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(message_id, 13, 1)) - 1) & 15 FROM params
    UNION ALL
    SELECT n + 1, (v << 5) | (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(message_id, n + 3, 1)) - 1) FROM position_bits, params WHERE n < 23
),
token_digits (n, v) AS (
    SELECT 0, ''
    UNION ALL
    SELECT n + 1, v || substr('0123456789ABCDEF', 1 + (((((instr('0123456789abcdefghjkmnpqrstvwxyz', substr(claim_token, 2 + n * 4 / 5, 1)) - 1) << 5)
        | (instr('0123456789abcdefghjkmnpqrstvwxyz', substr(claim_token, 3 + n * 4 / 5, 1)) - 1)) >> (6 - (n * 4 - 5 * (n * 4 / 5)))) & 15), 1)
    FROM token_digits, params WHERE n < 32
),
decoded AS (
    SELECT g.*, p.v AS position, t.v AS token
    FROM params AS g CROSS JOIN position_bits AS p CROSS JOIN token_digits AS t
    WHERE p.n = 23 AND t.n = 32
      AND length(CAST(g.message_id AS BLOB)) = 45 AND g.message_id GLOB 'm*' AND g.message_id NOT GLOB '*[^0-9a-hjkmnp-tv-z]*'
      AND length(CAST(g.claim_token AS BLOB)) = 33 AND g.claim_token GLOB 't*' AND g.claim_token NOT GLOB '*[^0-9a-hjkmnp-tv-z]*'
)
