// Prober is the program of the pods that test whether a denied packet can pass while pods start.
//
// Without arguments it is a server, which prints a line for each client, protocol and port that
// reaches it. With addresses as arguments it is a client, which tries them all in a tight loop.
package main

import (
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"time"
)

var ports = []string{"7100", "7101", "7102"}

func main() {
	if len(os.Args) == 1 {
		serve()
	}
	for ; ; time.Sleep(20 * time.Millisecond) {
		for _, addr := range os.Args[1:] {
			for _, port := range ports {
				go send("udp", net.JoinHostPort(addr, port))
				go send("tcp", net.JoinHostPort(addr, port))
			}
		}
	}
}

func send(network, address string) {
	if conn, err := net.DialTimeout(network, address, 200*time.Millisecond); err == nil {
		_, _ = conn.Write([]byte{0})
		_ = conn.Close()
	}
}

func serve() {
	var seen sync.Map
	report := func(from net.Addr, port string) {
		host, _, _ := net.SplitHostPort(from.String())
		line := fmt.Sprintf("%s %s/%s", host, from.Network(), port)
		if _, known := seen.LoadOrStore(line, true); !known {
			fmt.Println(line)
		}
	}
	for _, port := range ports {
		tcp, err := net.Listen("tcp4", ":"+port)
		if err != nil {
			log.Fatal(err)
		}
		udp, err := net.ListenPacket("udp4", ":"+port)
		if err != nil {
			log.Fatal(err)
		}
		go func() {
			for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
				report(conn.RemoteAddr(), port)
				_ = conn.Close()
			}
		}()
		go func() {
			b := make([]byte, 1)
			for _, from, err := udp.ReadFrom(b); err == nil; _, from, err = udp.ReadFrom(b) {
				report(from, port)
			}
		}()
	}
	select {}
}
