//go:build !linux

package namespace

import "errors"

// The files for Linux document these functions.

func Open(string) (*Handle, error) { return nil, errors.ErrUnsupported }

func (*Handle) Identity() (Identity, error) { return Identity{}, errors.ErrUnsupported }

func OpenContainer(string) (*Handle, error) { return nil, errors.ErrUnsupported }

func Inode(string) uint64 { return 0 }

func Search(Identity) string { return "" }

func Resolve(string) (string, error) { return "", errors.ErrUnsupported }

func IsOwn(string) bool { return false }

func (*Handle) Do(func() error) error { return errors.ErrUnsupported }

func (*Handle) ID() int { return -1 }

func New() (*Handle, error) { return nil, errors.ErrUnsupported }
