// Command station joins an overlay network as a host, and runs a web server and a multicast chat
// on that network. It needs no privileges. Set IPV6=1 to give it an IPv6 address too.
//
//	PASSWORD=$(cat weaver-password) station anna 10.0.0.5
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"

	"github.com/overweave/overweave/sleeve/station"
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: station HOSTNAME [PEER...]")
	}
	password := os.Getenv("PASSWORD")
	if password == "" {
		log.Fatal("PASSWORD is not set; give all hosts the same random password")
	}

	n, err := station.Join(context.Background(), station.Config{
		Hostname: os.Args[1], Peers: os.Args[2:], Password: password, IPv6: os.Getenv("IPV6") != "",
	})
	check(err)
	web, err := n.Listen("tcp", ":80")
	check(err)
	go http.Serve(web, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "Hello from", n.Hostname())
	}))
	chat, err := n.JoinGroup("239.1.1.1:5000")
	check(err)
	fmt.Println("http://"+n.Hostname(), n.Addr())
	go io.Copy(os.Stdout, chat)
	_, err = io.Copy(chat, os.Stdin) // a datagram for each line
	check(err)
	check(n.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
