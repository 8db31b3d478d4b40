package drive

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	mathrand "math/rand/v2"
	"strings"
	"time"
)

// OrderBodies describes the production profile's payloads in benchmark reports.
const OrderBodies = "JSON (an order with line items)"

// event is the payload of a message in the production profile. The client of each queue under test
// encodes it as JSON and decodes it for the handler.
type event struct {
	// Key is a random UUID, and the message's idempotency key.
	Key string `json:"key" river:"unique"`
	// Fail makes the first attempt fail.
	Fail bool `json:"fail"`
	// Sent is the time of the enqueue call, in microseconds since the load generator started.
	Sent  int64 `json:"sent"`
	Order Order `json:"order,omitzero"`
	// Note takes the place of Order in a small payload.
	Note string `json:"note,omitempty"`
}

// Order is a typical application document. It mixes repetitive text (field names and common words)
// with random ids, so it is about as compressible as real JSON.
type Order struct {
	ID       string      `json:"id"`
	Customer string      `json:"customer_id"`
	Email    string      `json:"email"`
	Address  string      `json:"shipping_address"`
	Created  string      `json:"created_at"`
	Items    []OrderItem `json:"items"`
	Note     string      `json:"note"`
}

// OrderItem is one line of an Order.
type OrderItem struct {
	ID       string `json:"id"`
	SKU      string `json:"sku"`
	Title    string `json:"title"`
	Quantity int    `json:"quantity"`
	Price    int    `json:"unit_price_cents"`
	Currency string `json:"currency"`
}

// Orders returns random orders. A JSON message payload that contains one order is about size bytes
// long.
func Orders(size int) []Order {
	orders := make([]Order, 16)
	for i := range orders {
		e := event{Key: newUUID(), Sent: time.Minute.Microseconds(), Order: Order{
			ID: newUUID(), Customer: newUUID(), Email: randomText(12) + "@example.com", Address: words(60),
			Created: time.Now().UTC().Format(time.RFC3339),
		}}
		room := func() int {
			text, _ := json.Marshal(e) //nolint:errchkjson // an event holds only strings, integers and booleans
			return size - len(text)
		}
		for room() > 250 {
			e.Order.Items = append(e.Order.Items, OrderItem{
				ID: newUUID(), SKU: rand.Text()[:10], Title: words(40),
				Quantity: 1 + mathrand.IntN(5), Price: mathrand.IntN(20_000), Currency: "EUR",
			})
		}
		e.Order.Note = words(max(room(), 0))
		orders[i] = e.Order
	}
	return orders
}

// words returns size bytes of random words.
func words(size int) string {
	all := strings.Fields(`adjustable aluminum black blue bottle cable ceramic charger compact cotton desk
		folding glass green jacket kettle lamp large leather medium notebook organic portable rechargeable
		shelf small stainless steel travel waterproof wireless wooden`)
	var text strings.Builder
	for text.Len() < size {
		text.WriteString(all[mathrand.IntN(len(all))] + " ")
	}
	return text.String()[:size]
}

// newUUID returns 128 random bits in the format of a UUID.
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
