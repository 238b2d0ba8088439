// Package mapcost has benchmarks of the CPU time that a gossip.Map needs on encrypted routers over
// loopback. The time covers all peers, which run in one process.
//
//	go test -C internal/bench ./mapcost -bench . -benchtime 10x
package mapcost
