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

	dialer := &pake.Dialer{Config: config}
	client := http.Client{Transport: &http.Transport{DialContext: dialer.DialContext}}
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

// An HTTP server replaces its password, and its handler finds the client that still has the old password.
func ExampleListener_SetPasswords() {
	oldPassword, newPassword := rand.Text(), rand.Text()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	listener := pake.NewListener(tcp, pake.Config{Password: oldPassword})

	// ConnContext runs before the handshake, so it passes on the connection and not the answer.
	type connKey struct{}
	server := &http.Server{
		ConnContext: func(ctx context.Context, conn net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, conn)
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			conn := r.Context().Value(connKey{}).(*pake.Conn)
			fmt.Fprint(w, "old password: ", conn.UsesPassword(oldPassword))
		}),
	}
	go server.Serve(listener)
	defer server.Close()

	get := func(password string) {
		dialer := &pake.Dialer{Config: pake.Config{Password: password}}
		client := http.Client{Transport: &http.Transport{DialContext: dialer.DialContext}}
		defer client.CloseIdleConnections()

		resp, err := client.Get("http://" + listener.Addr().String())
		if err != nil {
			fmt.Println("refused:", errors.Is(err, pake.ErrPassword))
			return
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		fmt.Println(string(body))
	}

	if err := listener.SetPasswords(newPassword, oldPassword); err != nil {
		log.Fatal(err)
	}
	get(oldPassword)
	get(newPassword)

	if err := listener.SetPasswords(newPassword); err != nil {
		log.Fatal(err)
	}
	get(oldPassword)
	// Output:
	// old password: true
	// old password: false
	// refused: true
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
