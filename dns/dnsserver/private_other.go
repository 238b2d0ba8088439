//go:build !linux

package dnsserver

import "net"

// Sockets can be passed to another process only on Linux, so they need no mark here.

func markPrivate(*net.UDPConn) error { return nil }

func isMarkedPrivate(*net.UDPConn) (bool, error) { return false, nil }
