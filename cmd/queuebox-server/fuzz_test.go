package main

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/config"
)

// printed returns text as a process with the given argument would print it.
func printed(argument, text string) string {
	loader := config.NewLoader(nil)
	loader.LearnArguments([]string{"--storage=" + argument})
	return loader.Secrets.Text(text)
}

// FuzzStorageURL checks that neither the banner nor an error shows a password, even if the user did
// not escape it, wrote a connection string instead of a URL, or gave it to the wrong flag.
func FuzzStorageURL(f *testing.F) {
	const secret = "canary5" // too short to be masked outside its URL
	for _, special := range []string{"", "/", "12/", "?", "#", "@", ":", "%", " ", "@h/", "1?user=", "1?", "=", `"`, "\n"} {
		f.Add(special, "", "")
		f.Add("", special, "&schema=s")
		f.Add("@", special, "&%")
	}
	f.Add("1?", "=x", "")
	f.Fuzz(func(t *testing.T, before, after, parameters string) {
		if strings.Contains(before+after+parameters, secret) {
			return
		}
		password := before + secret + after
		urls := []string{"host=db password=" + password, "Server=db;Password=" + password, "app:" + password + "@tcp(db)/app", "sqlite://" + before + "?" + parameters}
		for scheme, rest := range map[string]string{
			"postgres": "db/app?sslmode=disable", "mysql": "db/app?tls=false", "sqlserver": "db?database=app", "mongodb": "db/app?tls=true",
		} {
			urls = append(urls, scheme+"://app:"+password+"@"+rest+parameters)
			for _, name := range []string{"password", "other"} {
				urls = append(urls, scheme+"://app@"+rest+"&"+name+"="+url.QueryEscape(password)+"&"+parameters)
			}
		}
		for _, u := range urls {
			var out strings.Builder
			for _, err := range []error{checkStorage(u, ""), checkStorage("sqlite://a.db", u), fmt.Errorf("open %s: want %[1]q", u)} {
				if err != nil {
					printError(&out, err, exitUsage)
				}
			}
			require.NotContains(t, printed(u, out.String()+describeStorage(u)), secret, u)
		}
	})
}
