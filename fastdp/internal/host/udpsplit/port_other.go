//go:build !linux

package udpsplit

import (
	"context"
	"errors"
)

type linuxBridge string

func (linuxBridge) prepare(MAC) (bool, error)             { return false, errors.ErrUnsupported }
func (linuxBridge) watch() (func(context.Context), error) { return nil, errors.ErrUnsupported }
