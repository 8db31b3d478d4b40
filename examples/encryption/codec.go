// Package encryption shows a codec that encrypts payloads and results in the client, so that
// neither the server nor its database can read them. Copy it into your application:
//
//	codec, err := encryption.NewCodec("2026-06", map[string][]byte{"2026-06": newKey, "2026-01": oldKey})
//	orders := queuebox.NewResultQueue[Order, Receipt](client, "orders").WithCodec(codec)
//
// To rotate, give the new key to all clients, and then make it the current one. Keep the old key
// until its messages are gone, because a message that no worker can decrypt uses up its attempts.
package encryption

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"fmt"
	"strings"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// Codec is a [queuebox.Codec] that encrypts JSON with AES-GCM. Its output is the key's id, a colon,
// a random nonce and the ciphertext.
type Codec struct {
	current string
	keys    map[string]cipher.AEAD
}

// NewCodec returns a Codec that encrypts with the key whose id is current, and decrypts with any of
// the keys. Each key should be 32 random bytes, and must encrypt fewer than 2^32 values.
func NewCodec(current string, keys map[string][]byte) (*Codec, error) {
	c := &Codec{current: current, keys: map[string]cipher.AEAD{}}
	for id, key := range keys {
		if strings.Contains(id, ":") {
			return nil, fmt.Errorf("key id %q contains a colon", id)
		}
		block, err := aes.NewCipher(key)
		if err == nil {
			c.keys[id], err = cipher.NewGCMWithRandomNonce(block)
		}
		if err != nil {
			return nil, fmt.Errorf("key %q: %w", id, err)
		}
	}
	if c.keys[current] == nil {
		return nil, fmt.Errorf("no key has the current id %q", current)
	}
	return c, nil
}

// ContentType implements [queuebox.Codec].
func (*Codec) ContentType() string { return "application/x-aes-gcm" }

// Marshal implements [queuebox.Codec].
func (c *Codec) Marshal(v any) ([]byte, error) {
	plain, err := queuebox.JSONCodec{}.Marshal(v)
	if err != nil {
		return nil, err
	}
	return c.keys[c.current].Seal([]byte(c.current+":"), nil, plain, []byte(c.current)), nil //nolint:gosec // NewGCMWithRandomNonce generates the nonce
}

// Unmarshal implements [queuebox.Codec]. The server stores its errors, so they quote no plaintext.
func (c *Codec) Unmarshal(data []byte, v any) error {
	id, sealed, _ := bytes.Cut(data, []byte(":"))
	key := c.keys[string(id)]
	if key == nil {
		return errors.New("the data is not encrypted with a known key")
	}
	plain, err := key.Open(nil, nil, sealed, id)
	if err != nil {
		return fmt.Errorf("decrypt with key %q: %w", id, err)
	}
	if (queuebox.JSONCodec{}).Unmarshal(plain, v) != nil {
		return fmt.Errorf("the decrypted data is not valid JSON for %T", v)
	}
	return nil
}
