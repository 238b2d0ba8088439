package diagnose

import "github.com/overweave/overweave/fastdp/node/problem"

// Conflict describes a subject that two owners claim. The code must be one that [ConflictKind] knows.
func Conflict(code problem.Code, subject, owner, other string) problem.Problem {
	p := code.New(subject, "%s conflict: %s is claimed by both %s and %s", ConflictKind(code), subject, owner, other)
	p.Owners = [2]string{owner, other}
	return p
}

// ConflictKind returns the word for the code of a conflict. Scripts read these words in the daemon's report.
func ConflictKind(code problem.Code) string {
	switch code {
	case problem.AddressConflict:
		return "address"
	case problem.RingConflict:
		return "ring"
	case problem.PeerNameConflict:
		return "peer name"
	case problem.AddressTakeover:
		return "takeover"
	}
	return string(code)
}
