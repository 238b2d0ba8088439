// Package pake turns any [net.Conn] and a shared password into an encrypted, authenticated connection.
// It works like crypto/tls, but needs no certificates. Its password-authenticated key exchange (PAKE)
// does not expose the password to offline guessing, and is also available by itself.
//
// This program connects a client to a server that has the same random password:
//
//	package main
//
//	import (
//		"crypto/rand"
//		"fmt"
//		"io"
//		"net"
//
//		"github.com/overweave/overweave/crypto/pake"
//	)
//
//	func main() {
//		config := pake.Config{Password: rand.Text()} // in production, both ends read it from a file
//		listener := pake.NewListener(must(net.Listen("tcp", "127.0.0.1:0")), config)
//		go func() {
//			server := must(listener.Accept())
//			defer server.Close()
//			must(fmt.Fprint(server, "hello over an encrypted connection"))
//		}()
//		client := pake.Client(must(net.Dial("tcp", listener.Addr().String())), config)
//		fmt.Println(string(must(io.ReadAll(client))))
//	}
//
//	func must[T any](value T, err error) T {
//		if err != nil {
//			panic(err)
//		}
//		return value
//	}
//
// It prints:
//
//	hello over an encrypted connection
//
// The first Read or Write runs the handshake. If the passwords differ, it fails at both ends with
// [ErrPassword]; a real server should log that error and continue. [Conn] describes deadlines,
// half-close, and how a reader tells a truncated stream from a complete stream.
//
// A [Dialer] connects and completes the handshake under one context, as HTTP and gRPC clients expect.
// A server can accept several passwords. [Listener.SetPasswords] changes them while it runs, and
// [Conn.UsesPassword] tells which password a client has used.
//
// # Password guessing
//
// An attacker can still guess online, but needs a new handshake for each attempt:
//
//   - A fake client tests one guess against all of the server's passwords. A [Listener] and [Server]
//     allow each source address 10 failures per second, and all sources together 650, after an initial
//     burst. [Respond] does not know the source of an offer, so its callers must limit the rate themselves.
//   - A fake server tests up to [MaxPasswords] guesses against the client's password. Only the rate at
//     which the client reconnects limits this, so back off after a failed handshake.
//
// These rates still allow millions of guesses per day, so use a random password, such as the result of
// [crypto/rand.Text]. Anybody who knows the password can act as either end.
//
// # The key exchange
//
// The exchange combines CPace over ristretto255 with ML-KEM-768, so that recorded traffic stays secret
// unless both are broken. To get a session key for a transport of your own, carry its three messages
// yourself:
//
//	initiator, offer := pake.Start(password, context)
//	responder, answer, err := pake.Respond(passwords, context, offer)
//	result, confirmation, err := initiator.Finish(answer)
//	result, err := responder.Finish(confirmation)
//
// The initiator uses one password, and the responder accepts several, which allows a password to be
// replaced without an outage. The context names the protocol and holds everything that was negotiated
// before. If the contexts differ, the exchange fails as it does for a wrong password.
//
// The [connection protocol] and the [handshake protocol] specify the messages. The construction has had
// no independent review.
//
// [connection protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/conn.md
// [handshake protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/handshake.md
package pake
