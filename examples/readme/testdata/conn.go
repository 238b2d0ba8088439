package main

import (
	"fmt"
	"io"
	"net"
	"time"

	"github.com/overweave/overweave/crypto/pake"
)

// dial connects to the other program, as soon as that program listens.
func dial() net.Conn {
	for range time.Tick(10 * time.Millisecond) {
		if conn, err := net.Dial("tcp", other+":6783"); err == nil {
			return conn
		}
	}
	return nil
}

func main() {
	listener, err := net.Listen("tcp", listen.String())
	check(err)
	tcp := dial()
	serve := func(l net.Listener) {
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
