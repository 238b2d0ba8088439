package problem

// NewConflict returns the problem that two owners claim one subject. c must be [AddressConflict],
// [AddressTakeover], [RingConflict] or [PeerNameConflict].
func (c Code) NewConflict(subject, owner, other string) Problem {
	p := c.New(subject, "%s conflict: %s is claimed by both %s and %s", c.ConflictKind(), subject, owner, other)
	p.Owners = [2]string{owner, other}
	return p
}

// ConflictKind returns the word for the code of a conflict, such as "address". Use it to group the problems
// that have [Problem.Owners]. Scripts read these words in the daemon's report, so the words are stable.
func (c Code) ConflictKind() string {
	switch c {
	case AddressConflict:
		return "address"
	case RingConflict:
		return "ring"
	case PeerNameConflict:
		return "peer name"
	case AddressTakeover:
		return "takeover"
	}
	return string(c)
}
