package main

import (
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzStorageURL checks that neither the banner nor a validation error shows a password, even if
// the user did not escape it or wrote a connection string instead of a URL.
func FuzzStorageURL(f *testing.F) {
	const secret = "canary5ecret"
	for _, special := range []string{"", "/", "12/", "?", "#", "@", ":", "%", " ", "@h/"} {
		f.Add(special, "", "")
		f.Add("", special, "&schema=s")
		f.Add("@", special, "&%")
	}
	f.Fuzz(func(t *testing.T, before, after, parameters string) {
		password := before + secret + after
		if strings.Contains(password, "?") && strings.Contains(password, "=") {
			return // unescaped, this can be a valid URL with other parameters and no password
		}
		urls := []string{"host=db password=" + password, "Server=db;Password=" + password, "sqlite://" + before + "?" + parameters}
		for scheme, rest := range map[string]string{"postgres": "db/app?sslmode=disable", "mysql": "db/app?tls=false", "sqlserver": "db?database=app"} {
			urls = append(urls, scheme+"://app:"+password+"@"+rest+parameters)
			for _, name := range []string{"password", "pwd"} {
				urls = append(urls, scheme+"://app@"+rest+"&"+name+"="+url.QueryEscape(password)+"&"+parameters)
			}
		}
		for _, u := range urls {
			if err := checkStorage(u, ""); err != nil {
				require.NotContains(t, err.Error(), secret, u)
				require.NotContains(t, checkStorage("sqlite://a.db", u).Error(), secret, u)
			} else {
				require.NotContains(t, describeStorage(u), secret, u)
			}
		}
	})
}
