//go:build !linux

package main

func keepTempFilesInMemory() {}
