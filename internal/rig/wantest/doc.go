// Package wantest runs the engines of whole hosts on simulated time, over links that are slow, long, lossy
// or metered. It contains only tests.
package wantest
