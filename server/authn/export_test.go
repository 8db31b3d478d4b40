package authn

// Check returns an error unless data is a valid auth file.
func Check(data []byte) error {
	_, _, err := parse(data)
	return err
}
