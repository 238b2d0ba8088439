// Package packet coalesces TCP segments and UDP datagrams, hashes flows, and copies congestion marks. It does not depend on links
// or sockets.
package packet
