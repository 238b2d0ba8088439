//go:build !linux

package main

import "net"

// restrict returns l, because only Linux tells which user has opened a TCP connection.
func (*joinFlags) restrict(l net.Listener) net.Listener { return l }
