package pake_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"sync"

	"github.com/overweave/overweave/crypto/pake"
)

// An HTTP server and its clients, protected by a password instead of certificates.
func ExampleNewListener() {
	config := pake.Config{Password: rand.Text(), Context: "greeter 1"}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	defer listener.Close()

	greet := func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }
	go http.Serve(pake.NewListener(listener, config), http.HandlerFunc(greet))

	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		tcp, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		conn := pake.Client(tcp, config)
		if err := conn.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial}}
	defer client.CloseIdleConnections()

	resp, err := client.Get("http://" + listener.Addr().String())
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	fmt.Println(string(body), err)
	// Output: hello <nil>
}

// Both ends learn that their passwords differ.
func ExampleConn_HandshakeContext() {
	a, b := net.Pipe()
	client := pake.Client(a, pake.Config{Password: "one password"})
	defer client.Close()
	server := pake.Server(b, pake.Config{Password: "another password"})
	defer server.Close()

	served := make(chan error)
	go func() { served <- server.HandshakeContext(context.Background()) }()
	err := client.HandshakeContext(context.Background())

	fmt.Println(errors.Is(err, pake.ErrPassword), errors.Is(<-served, pake.ErrPassword))
	// Output: true true
}

// A proxy must pass on how each direction has ended. With only io.Copy and a deferred Close, it would
// turn a truncated input into a clean end.
func ExampleConn_CloseWrite_proxy() {
	forward := func(dst, src *pake.Conn) {
		_, err := io.Copy(dst, src)
		if err == nil {
			err = dst.CloseWrite() // the other direction stays open
		}
		if err != nil {
			// Closing the underlying connections makes both peers read an error instead of io.EOF.
			dst.NetConn().Close()
			src.NetConn().Close()
		}
	}
	proxy := func(a, b *pake.Conn) {
		defer a.Close()
		defer b.Close()

		var wg sync.WaitGroup
		wg.Go(func() { forward(a, b) })
		wg.Go(func() { forward(b, a) })
		wg.Wait()
	}

	config := pake.Config{Password: rand.Text()}
	connect := func() (client, server *pake.Conn) {
		a, b := net.Pipe()
		return pake.Client(a, config), pake.Server(b, config)
	}

	for _, message := range []string{"complete", "truncated"} {
		client, front := connect()
		back, server := connect()
		go proxy(front, back)

		fmt.Fprint(client, message)
		io.ReadFull(server, make([]byte, len(message)))
		if message == "truncated" {
			client.NetConn().Close()
		}
		client.Close()

		_, err := server.Read(make([]byte, 1))
		fmt.Printf("%s: %v\n", message, err)
		server.Close()
	}
	// Output:
	// complete: EOF
	// truncated: pake: read: connection ended without an authenticated close: unexpected EOF
}

// The key exchange by itself, with a responder that accepts two passwords.
func ExampleStart() {
	context := []byte("my protocol, version 1")
	accepted := [][]byte{[]byte("new password"), []byte("old password")}

	initiator, offer := pake.Start([]byte("old password"), context)
	responder, answer, err := pake.Respond(accepted, context, offer)
	if err != nil {
		log.Fatal(err)
	}
	ours, confirmation, err := initiator.Finish(answer)
	if err != nil {
		log.Fatal(err)
	}
	theirs, err := responder.Finish(confirmation)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ours.Key == theirs.Key, theirs.Index)
	// Output: true 1
}
