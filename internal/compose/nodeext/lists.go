package nodeext

import "context"

type storedListsKey struct{}

// WithStoredLists returns a context for a request whose access lists are not new, because a container runtime has
// stored them and repeats them at each start. A node then accepts the rules that it would refuse in a new list.
func WithStoredLists(ctx context.Context) context.Context {
	return context.WithValue(ctx, storedListsKey{}, true)
}

// HasStoredLists reports whether ctx comes from [WithStoredLists].
func HasStoredLists(ctx context.Context) bool { return ctx.Value(storedListsKey{}) != nil }
