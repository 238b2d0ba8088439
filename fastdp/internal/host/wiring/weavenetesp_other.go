//go:build !linux

package wiring

func endWeaveNetEncryption(bool) error { return nil }
