package optional

import "sync/atomic"

// CanWait reports whether data is a [DeferrableData] that can wait.
func CanWait(data any) bool {
	deferrable, ok := data.(DeferrableData)
	return ok && deferrable.CanWait()
}

// A Change is one write to a gossip.Map. For a gossip.State, all fields are zero.
type Change struct {
	Key      string
	Value    string
	Replaces bool   // the key had a value
	Old      string // that value
}

// Routine holds the rule that says which changes of a gossip.Map or a gossip.State can wait, in the sense of
// [DeferrableData]. Both types embed it under an unexported name, so that they need no exported method.
// Without a rule, no change can wait.
type Routine struct {
	rule atomic.Pointer[func(Change) bool]
}

func (r *Routine) routine() *Routine { return r }

// Replicated is a *gossip.Map or a *gossip.State.
type Replicated interface{ routine() *Routine }

// SetRoutine sets the rule of r. The rule may be called with the locks of r held, or later and concurrently.
// It is never called for a deletion.
func SetRoutine(r Replicated, rule func(Change) bool) { r.routine().rule.Store(&rule) }

// HasRoutine reports whether r has a rule.
func HasRoutine(r Replicated) bool { return r.routine().rule.Load() != nil }

// IsRoutine applies the rule of r to a change.
func IsRoutine(r Replicated, c Change) bool {
	rule := r.routine().rule.Load()
	return rule != nil && (*rule)(c)
}

// AnyChange is the rule for data that is never urgent.
func AnyChange(Change) bool { return true }

// NewKey is the rule for a map in which only replaced and deleted values are urgent.
func NewKey(c Change) bool { return !c.Replaces }
