package problem

// Problems with access rules.
const (
	RefusalFailed  Code = "refusal-failed"
	RulesDoubtful  Code = "rules-doubtful"
	RulesLost      Code = "rules-lost"
	RulesSpoofable Code = "rules-spoofable"
)

var accessKinds = []Kind{{
	Code:    RefusalFailed,
	Meaning: "An access list has @refuse, but the host can only drop the denied packets",
	Remedy:  "remove the cause that the message names, and restart",
	Warning: true,
}, {
	Code:    RulesDoubtful,
	Meaning: "An access rule is valid, but probably does not mean what its author intended",
	Remedy:  "rewrite the rule as the message suggests",
	Warning: true,
}, {
	Code:    RulesLost,
	Meaning: "A workload is cut off, because its access rules were lost with the state file or in a rollback",
	Remedy:  "attach the workload again with its rules, or detach it",
}, {
	Code:    RulesSpoofable,
	Meaning: "A workload without the address guard could pose as a client that an access rule names",
	Remedy:  "upgrade those hosts and restart their workloads, or set Settings.Host.SpoofGuard on them",
	Warning: true,
}}
