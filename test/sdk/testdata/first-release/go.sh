sed -i.bak 's/^type Order struct{ ID int64 }/type Order struct{ ID int64; Carrier Carrier }/' main.go
cat >>main.go <<'END_OF_FILE'

type Carrier string

func (c *Carrier) UnmarshalText(text []byte) error {
	if len(text) > 0 && string(text) != "post" {
		return errors.New("unknown carrier")
	}
	*c = Carrier(text)
	return nil
}
END_OF_FILE
go build -o shop .
