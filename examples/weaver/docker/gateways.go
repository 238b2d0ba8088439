package docker

import (
	"bytes"
	"io"
	"net/http"
	"regexp"
	"strings"
)

var gatewayWithLength = regexp.MustCompile(`("Gateway":"[0-9a-f:]+)/\d+"`)

// fixGateways repairs the descriptions of networks. Docker up to 28.0 reports the IPv6 gateway of a
// network that was created without --subnet with a prefix length, which the client cannot decode.
func fixGateways(r *http.Response) {
	if r.Request != nil && r.Request.Method == http.MethodGet && strings.Contains(r.Request.URL.Path, "/networks") {
		r.Body, r.ContentLength = &fixedBody{ReadCloser: r.Body}, -1
	}
}

// fixedBody reads the original body only on demand, because a response hook must not read it.
type fixedBody struct {
	io.ReadCloser
	fixed io.Reader
}

func (b *fixedBody) Read(p []byte) (int, error) {
	if b.fixed == nil {
		text, err := io.ReadAll(b.ReadCloser)
		if err != nil {
			return 0, err
		}
		b.fixed = bytes.NewReader(gatewayWithLength.ReplaceAll(text, []byte(`$1"`)))
	}
	return b.fixed.Read(p)
}
