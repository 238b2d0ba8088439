//go:build !linux

package udpsplit

import "errors"

func prepare(string, MAC) (bool, error) { return false, errors.ErrUnsupported }
