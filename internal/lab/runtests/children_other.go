//go:build !linux

package main

// Tests start daemons only on Linux.

func adoptOrphans() error            { return nil }
func reapChildren(int) (stop func()) { return func() {} }
func killChildren() error            { return nil }
