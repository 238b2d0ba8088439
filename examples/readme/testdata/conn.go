package main

import (
	"fmt"
	"io"
	"net"
	"time"

	"github.com/overweave/overweave/crypto/pake"
)

// await returns when the other program listens.
func await(address string) {
	for range time.Tick(10 * time.Millisecond) {
		if conn, err := net.Dial("tcp", address); err == nil {
			conn.Close()
			return
		}
	}
}

func main() {
	tcp, err := net.Listen("tcp", listen.String())
	check(err)
	address := other + ":6783"
	await(address)
	serve := func(l net.Listener) {
		probe, err := l.Accept() // from the other program's await
		check(err)
		probe.Close()

		conn, err := l.Accept()
		check(err)
		_, err = fmt.Fprint(conn, "hello from "+host)
		check(err)
		check(conn.Close())
	}
	// readme_test.go inserts the example from the documentation here.
	fmt.Println(string(message))
	done()
}
