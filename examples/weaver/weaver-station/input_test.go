package main

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseForward(t *testing.T) {
	for text, want := range map[string]forward{
		"5432:db.shop:5433":       {"localhost:5432", "db.shop", "5433"},
		"Web_1:080":               {"localhost:80", "Web_1", "80"},
		"0.0.0.0:0:10.32.0.1:80":  {"0.0.0.0:0", "10.32.0.1", "80"},
		"[::1]:8080:[fd00::5]:80": {"[::1]:8080", "fd00::5", "80"},
	} {
		got, err := parseForward(text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, text := range []string{"", "db", "8080:80", "db:0", "70000:db:1", "1:db:70000", ":1:db:1", "1:fd00::5:80", "53:db:53/udp"} {
		_, err := parseForward(text)
		require.ErrorContains(t, err, "invalid forward", text)
	}
}

func FuzzParseForward(f *testing.F) {
	f.Add("[::1]:8080:db.shop:80")
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := parseForward(text); err == nil {
			host, _, err := net.SplitHostPort(got.local)
			require.NoError(t, err)
			require.True(t, host == localhost || strings.HasPrefix(strings.TrimPrefix(text, "["), host), "listens on %s", host)
		}
	})
}

func TestMistakes(t *testing.T) {
	for args, want := range map[string]string{
		"forward --peer 127.0.0.1":                            "name a port",
		"forward 0:db:1":                                      "--peer: name at least one host",
		"forward 0:db:1 --peer 127.0.0.1 --password-file=":    "--password-file: the file name is empty",
		"proxy --listen 0 --peer 127.0.0.1 --min-security no": "--min-security",
		"proxy --listen 0 --peer 127.0.0.1 --uplink-rate 9M":  "--uplink-rate: invalid rate",
		"proxy --listen 127.0.0.1":                            "missing port",
	} {
		root := newRoot()
		root.SetArgs(strings.Fields(args))
		require.ErrorContains(t, root.ExecuteContext(t.Context()), want, args)
	}
}

type script struct {
	io.Reader
	io.Writer
}

const greeting = "\x05\x02\x02\x00"

func TestRefusedRequests(t *testing.T) {
	for request, response := range map[string]string{
		"GET / HTTP/1.1\r\n": "",
		"\x05\x01\x02":       "\x05\xff",
		greeting + "\x05\x03\x00\x01\x0a\x20\x00\x01\x00\x35": "\x05\x00\x05\x07",
		greeting + "\x05\x01\x00\x03\x00\x00\x50":             "\x05\x00\x05\x08",
	} {
		var out bytes.Buffer
		_, _, err := readRequest(script{strings.NewReader(request), &out})
		require.Error(t, err)
		require.Equal(t, response, string(out.Next(4)))
	}
}

// TestRandomRequests checks that requests are read exactly, and that truncated requests fail.
func TestRandomRequests(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		name, port := strings.Repeat("n", 1+random.IntN(255)), random.IntN(1<<16)
		request := greeting + string([]byte{5, 1, 0, 3, byte(len(name))}) + name + string([]byte{byte(port >> 8), byte(port)})
		in := strings.NewReader(request + "data")
		gotHost, gotPort, err := readRequest(script{in, io.Discard})
		require.NoError(t, err)
		require.Equal(t, []any{name, fmt.Sprint(port), len("data")}, []any{gotHost, gotPort, in.Len()})
		_, _, err = readRequest(script{strings.NewReader(request[:random.IntN(len(request))]), io.Discard})
		require.Error(t, err)
	}
}

func FuzzReadRequest(f *testing.F) {
	f.Add(greeting + "\x05\x01\x00\x03\x02db\x00\x50")
	f.Fuzz(func(t *testing.T, request string) {
		host, _, err := readRequest(script{strings.NewReader(request), io.Discard})
		require.Equal(t, err == nil, host != "")
	})
}
