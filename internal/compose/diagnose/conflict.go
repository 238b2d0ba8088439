package diagnose

import "github.com/overweave/overweave/fastdp/node/problem"

// Conflict describes a subject that two owners claim. The code must be one of [ConflictCodes].
func Conflict(code problem.Code, subject, owner, other string) problem.Problem {
	p := code.New(subject, "%s conflict: %s is claimed by both %s and %s", ConflictKind(code), subject, owner, other)
	p.Owners = [2]string{owner, other}
	return p
}

// ConflictCodes returns the codes of conflicts by their kind. The daemon's report has released these words.
func ConflictCodes() map[string]problem.Code {
	return map[string]problem.Code{
		"address": problem.AddressConflict, "ring": problem.RingConflict, "peer name": problem.PeerNameConflict, "takeover": problem.AddressTakeover,
	}
}

// ConflictKind is the inverse of [ConflictCodes].
func ConflictKind(code problem.Code) string {
	for kind, c := range ConflictCodes() {
		if c == code {
			return kind
		}
	}
	return string(code)
}
