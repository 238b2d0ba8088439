//go:build !linux

package weavenet

func isLocked(string) bool { return false }
