//go:build !linux

package memlock

// Raise does nothing.
func Raise() {}
