//go:build !linux

package transport

import "net"

// Unanswered always reports false, because only Linux exposes retransmission counts. On other
// systems a connection to a dead host ends after ReadTimeout.
func Unanswered(net.Conn) bool { return false }
