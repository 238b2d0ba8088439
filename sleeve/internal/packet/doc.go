// Package packet coalesces TCP segments, hashes flows, and copies congestion marks. It does not depend on links
// or sockets.
package packet
