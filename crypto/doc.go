// Package crypto and its subpackage [pake] encrypt and authenticate traffic between programs that share
// a password. To secure a [net.Conn], use package pake, which works like crypto/tls without
// certificates. Package crypto itself has the lower-level parts: sealed datagrams and messages, replay
// windows, key derivation and ciphers.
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
// # Sealing datagrams and messages
//
// To seal a message is to encrypt and authenticate it.
// Each end of a connection calls [GenerateKeyPair] and sends its public key to the other end. It
// then creates a session, which consists of a sealer for outgoing messages and an opener for
// incoming messages. There are two kinds of session:
//
//   - [KeyPair.DatagramSession] is for datagrams, which may be lost or reordered. Each datagram
//     carries a sequence number, and the opener rejects replays (see [Window]).
//   - [KeyPair.StreamSession] is for messages that arrive reliably and in order, as on a TCP
//     connection. If a message fails to open, the stream must be closed.
//
// Creating a session succeeds even if the two ends have different passwords. The mismatch shows
// when the first message fails with [ErrOpen].
//
// Use a long, random password. An attacker who takes part in a key exchange, or who replaces the
// public keys in transit, can run an offline dictionary attack at a cost of one SHA-256 per guess.
// Package [pake] does not have this weakness.
//
// Messages are sealed with NaCl secretbox (XSalsa20 and Poly1305), compatibly with Weave Net 2.8.
// Both directions use the same key, and their nonces differ in the first byte. The format is
// specified in sections 2.5 and 2.6 of the [mesh protocol] and section 5 of the [sleeve protocol]. To
// use another cipher, derive its keys with [Derive].
//
// Never seal with a fixed key, such as a key from a file or a hash of the password. Sealers count their
// nonces from zero, so a second connection or a restart would repeat the key stream.
//
// The standard library also has a package named crypto. If you need both, import this package as
// owcrypto.
//
// [pake]: https://pkg.go.dev/github.com/overweave/overweave/crypto/pake
// [mesh protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-mesh.md
// [sleeve protocol]: https://github.com/overweave/overweave/blob/main/docs/protocol/weavenet-sleeve.md
package crypto
