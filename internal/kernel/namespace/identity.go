package namespace

import (
	"errors"
	"fmt"
)

// An Identity is what the kernel knows a network namespace by. All paths of a namespace yield the same Identity,
// whereas one path may lead to different namespaces over time. The zero value means that the namespace is unknown.
type Identity struct {
	Boot   string `json:"boot,omitempty"`   // the kernel starts its numbers again after a reboot
	Inode  uint64 `json:"inode"`            // given to a new namespace as soon as the old namespace is gone
	Cookie uint64 `json:"cookie,omitempty"` // never reused; zero before Linux 5.14
}

// IsZero reports whether the namespace is unknown.
func (id Identity) IsZero() bool { return id == Identity{} }

// Unique reports whether no later namespace can have the same Identity. If it reports false, the caller needs
// other proof that the namespace still exists, such as a veth pair that leads into the namespace.
func (id Identity) Unique() bool { return id.Cookie != 0 }

// A Ref refers to one network namespace without keeping the namespace alive.
type Ref struct {
	Path     string
	Identity Identity
}

// Identify returns a Ref for the namespace to which a path leads now. The errors are those of [Open].
func Identify(path string) (Ref, error) {
	ns, err := Open(path)
	if err != nil {
		return Ref{}, err
	}
	defer ns.Close()
	id, err := ns.Identity()
	return Ref{path, id}, err
}

// Open is like [OpenContainer], but the error also wraps [ErrNotFound] if the path now leads to another namespace.
func (r Ref) Open() (*Handle, error) {
	ns, err := OpenContainer(r.Path)
	if errors.Is(err, ErrOwn) {
		return nil, fmt.Errorf("%w: %w", ErrNotFound, err)
	} else if err != nil {
		return nil, err
	}
	id, err := ns.Identity()
	if err == nil && id != r.Identity {
		err = fmt.Errorf("%q: %w: the path now leads to another namespace", r.Path, ErrNotFound)
	}
	if err != nil {
		_ = ns.Close()
		return nil, err
	}
	return ns, nil
}

// Gone reports whether the path no longer leads to the namespace. The namespace may still have other paths.
func (r Ref) Gone() bool {
	ns, err := r.Open()
	if err == nil {
		_ = ns.Close()
	}
	return errors.Is(err, ErrNotFound)
}
