package cli

import (
	"errors"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBrowserGetsALinkThatWorksOnce(t *testing.T) {
	const url = "http://127.0.0.1:1/?token=secret"
	links, done := make(chan string), make(chan struct{})
	go func() {
		defer close(done)
		redirectOnce(t.Context(), url, func(link string) error {
			links <- link
			return nil
		})
	}()

	link := <-links
	require.NotContains(t, link, "secret")

	browser := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	response, err := browser.Get(link)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, url, response.Header.Get("Location"))

	<-done
	_, err = browser.Get(link)
	require.Error(t, err)

	// Without a browser, the command does not wait.
	redirectOnce(t.Context(), url, func(string) error { return errors.ErrUnsupported })
}
