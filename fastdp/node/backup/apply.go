package backup

// Options change how a node applies a backup.
type Options struct {
	// DryRun reports what would happen, and changes nothing.
	DryRun bool `json:"dryRun,omitempty"`

	// Host is the nickname or peer name, in the backup, of the part to apply. By default the node
	// applies the part with its own peer name, or else the part with its own nickname.
	Host string `json:"host,omitempty"`

	// Alone applies a backup of several hosts although the node has no peers. If another host has
	// the networks too, they conflict when the two hosts meet.
	Alone bool `json:"alone,omitempty"`

	// RenumberIPv6 moves everything in [Cluster.Range6] to the same place in the node's IPv6
	// range, including the prefixes in access lists. Use it on all hosts or on no host.
	RenumberIPv6 bool `json:"renumberIPv6,omitempty"`
}

// An Outcome says what applying a backup did with one item, or would do in a dry run.
type Outcome string

// The outcomes.
const (
	Created   Outcome = "created"   // the item was missing
	Unchanged Outcome = "unchanged" // the item exists as the backup describes it
	Differs   Outcome = "differs"   // the cluster differs from the backup, and was left alone
	Failed    Outcome = "failed"    // the item is still missing
)

// A Result is the outcome for one item of a backup.
type Result struct {
	Item    string  `json:"item"` // such as "network shop" or "workload vm1"
	Outcome Outcome `json:"outcome"`
	Detail  string  `json:"detail,omitempty"` // for an operator; the wording may change
}

// A FieldError is the error for a backup that is invalid, or that does not suit a node's settings.
type FieldError struct {
	// Path locates the value by its JSON keys, as in "hosts[0].workloads[2].addresses[1]".
	Path   string `json:"path"`
	Reason string `json:"reason"`
}

// Error returns the path and the reason.
func (e *FieldError) Error() string { return e.Path + ": " + e.Reason }
