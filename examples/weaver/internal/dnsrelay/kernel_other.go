//go:build !linux

package dnsrelay

import "errors"

func enter(Config) (kernel, *sockets, error) { return nil, nil, errors.ErrUnsupported }
func removeTable(string) error               { return errors.ErrUnsupported }
