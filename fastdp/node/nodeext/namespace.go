package nodeext

import "github.com/overweave/overweave/internal/kernel/namespace"

// A NamespaceID identifies a network namespace. All paths of a namespace yield the same ID, whereas
// one path may lead to different namespaces over time. The zero value matches no namespace.
type NamespaceID struct {
	Boot   string // the kernel's boot ID, because the numbers start again after a reboot
	Inode  uint64 // of the namespace's file; a new namespace may get the inode of a deleted namespace
	Cookie uint64 // as from SO_NETNS_COOKIE, and never reused; zero before Linux 5.14
}

// IdentifyNamespace returns the ID of the network namespace to which a path, such as
// /proc/PID/ns/net, leads now.
func IdentifyNamespace(path string) (NamespaceID, error) {
	ref, err := namespace.Identify(path)
	return NamespaceID(ref.Identity), err
}
