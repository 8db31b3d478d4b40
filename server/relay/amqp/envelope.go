package amqp

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
)

// maxExpiration is the longest expiration that RabbitMQ accepts: ten years, in milliseconds.
const maxExpiration = 315_360_000_000

// envelopeOf returns the route and the properties of a delivery. An absent property is empty.
func envelopeOf(d *amqp091.Delivery) map[string]string {
	number := func(n uint8) string {
		if n == 0 {
			return ""
		}
		return strconv.Itoa(int(n))
	}
	var timestamp string
	if !d.Timestamp.IsZero() {
		timestamp = textOf(d.Timestamp)
	}
	return map[string]string{
		"amqp-exchange":       d.Exchange,
		"amqp-routing-key":    d.RoutingKey,
		"amqp-app-id":         d.AppId,
		"amqp-correlation-id": d.CorrelationId,
		"amqp-delivery-mode":  number(d.DeliveryMode),
		"amqp-expiration":     d.Expiration,
		"amqp-message-id":     d.MessageId,
		"amqp-priority":       number(d.Priority),
		"amqp-reply-to":       d.ReplyTo,
		"amqp-timestamp":      timestamp,
		"amqp-type":           d.Type,
		"amqp-user-id":        d.UserId,
	}
}

// setProperty sets the property that a header of envelopeOf stands for, and reports whether there is
// one. The others remain headers: the destination chooses the route, every message is persistent,
// and RabbitMQ refuses a user id other than the connection's.
func setProperty(p *amqp091.Publishing, name, value string) (isProperty bool, _ error) {
	switch name {
	case "amqp-app-id":
		p.AppId = value
	case "amqp-correlation-id":
		p.CorrelationId = value
	case "amqp-message-id":
		p.MessageId = value
	case "amqp-reply-to":
		p.ReplyTo = value
	case "amqp-type":
		p.Type = value
	case "amqp-expiration":
		if n, err := strconv.ParseUint(value, 10, 64); err != nil || n > maxExpiration {
			return true, errors.New("is not a number of milliseconds of at most ten years")
		}
		p.Expiration = value
	case "amqp-priority":
		n, err := strconv.ParseUint(value, 10, 8)
		if err != nil {
			return true, errors.New("is not a number from 0 to 255")
		}
		p.Priority = uint8(n)
	case "amqp-timestamp":
		t, err := parseTime(value)
		if err != nil {
			return true, errors.New("is neither an RFC 3339 time nor a number of seconds")
		}
		p.Timestamp = t
	default:
		return false, nil
	}

	if len(value) > maxShortString {
		return true, fmt.Errorf("is longer than %d bytes", maxShortString)
	}
	return true, nil
}

// formatTime returns t in RFC 3339. Some publishers put milliseconds where AMQP has seconds, which
// gives a year that RFC 3339 cannot express. Such a time stays the number that they sent.
func formatTime(t time.Time) string {
	text, err := t.UTC().MarshalText()
	if err != nil {
		return strconv.FormatInt(t.Unix(), 10)
	}
	return string(text)
}

func parseTime(text string) (time.Time, error) {
	if seconds, err := strconv.ParseInt(text, 10, 64); err == nil {
		return time.Unix(seconds, 0), nil
	}
	return time.Parse(time.RFC3339, text)
}

// textOf returns a header's value as text. A table or an array becomes JSON.
func textOf(value any) string {
	switch value := value.(type) {
	case nil:
		return ""
	case []byte:
		return string(value)
	case time.Time:
		return formatTime(value)
	case amqp091.Decimal:
		divisor := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(value.Scale)), nil)
		return new(big.Rat).SetFrac(big.NewInt(int64(value.Value)), divisor).FloatString(int(value.Scale))
	case amqp091.Table, []any:
		text, _ := json.Marshal(jsonOf(value)) // cannot fail
		return string(text)
	default:
		return fmt.Sprint(value)
	}
}

// jsonOf replaces the values that JSON cannot express with their text.
func jsonOf(value any) any {
	switch value := value.(type) {
	case amqp091.Table:
		object := make(map[string]any, len(value))
		for name, member := range value {
			object[name] = jsonOf(member)
		}
		return object
	case []any:
		array := make([]any, len(value))
		for i, item := range value {
			array[i] = jsonOf(item)
		}
		return array
	case amqp091.Decimal:
		return json.Number(textOf(value))
	case time.Time:
		return textOf(value)
	case float32:
		return jsonOf(float64(value))
	case float64:
		if math.IsNaN(value) || math.IsInf(value, 0) {
			return textOf(value)
		}
	}
	return value
}
