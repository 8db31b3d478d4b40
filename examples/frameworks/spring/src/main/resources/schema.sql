CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, item text NOT NULL);
CREATE TABLE IF NOT EXISTS shipments (order_id bigint NOT NULL);
