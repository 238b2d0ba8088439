// Package problem defines the conditions on a host that need the operator's attention. A node lists
// its problems in Status.ProblemDetails, and a program adds its own problems to that list with
// Hooks.Problems.
//
//	for _, p := range n.Status().ProblemDetails {
//		if p.Code == problem.AddressConflict {
//			alert(p.Subject, p.Text, p.Remedy)
//		}
//	}
//
// Codes are stable, so alerts and scripts can rely on them. Texts and remedies may change in any
// release. [Kinds] returns the meaning and the remedy of each code, and [the list of problems]
// explains them for operators.
//
// [the list of problems]: https://github.com/overweave/overweave/blob/main/docs/reference/problems.md
package problem

import (
	"fmt"
	"slices"
)

// A Code identifies a kind of problem. It consists of lower-case words that are joined by hyphens.
type Code string

// A Problem reports a fault, or a requested feature that is not in effect. Its texts may contain
// names that come from other hosts, so escape them before you show them.
type Problem struct {
	Code Code `json:"code"`
	// Subject names the affected object, such as an address, a network, a peer or a workload. It is
	// empty if the problem concerns the whole host.
	Subject string `json:"subject,omitempty"`
	// Text describes the problem, and names the subject.
	Text string `json:"text"`
	// Remedy tells the operator how to fix the problem.
	Remedy string `json:"remedy"`
	// Owners describes the two parties of a conflict, such as "web on host1". Other problems have no owners.
	Owners [2]string `json:"owners,omitzero"`
	// Warning is true if the state may be deliberate, or is not known to affect a workload.
	Warning bool `json:"warning,omitempty"`
}

// String returns the text, followed by the remedy.
func (p Problem) String() string { return p.Text + "; " + p.Remedy }

// A Kind describes all problems that have the same code.
type Kind struct {
	Code    Code
	Meaning string
	Remedy  string
	Warning bool
}

// New returns a problem of kind k. The text is formatted as by [fmt.Sprintf].
func (k Kind) New(subject, format string, args ...any) Problem {
	return Problem{Code: k.Code, Subject: subject, Text: fmt.Sprintf(format, args...), Remedy: k.Remedy, Warning: k.Warning}
}

// NewEach returns a problem of kind k, without a subject, for each text that is not empty. Use it for a
// status that describes its faults in strings.
func (k Kind) NewEach(texts ...string) (list []Problem) {
	for _, text := range texts {
		if text != "" {
			list = append(list, k.New("", "%s", text))
		}
	}
	return list
}

var kinds = slices.Concat(peerKinds, hostKinds, addressKinds, networkKinds, accessKinds, routeKinds, nameKinds, settingKinds)

// Kinds returns the kinds of problems that a node reports.
func Kinds() []Kind {
	return slices.Clone(kinds)
}

// New returns a problem with the remedy and the severity that [Kinds] lists for c. For a code of your own,
// use [Kind.New].
func (c Code) New(subject, format string, args ...any) Problem {
	return c.kind().New(subject, format, args...)
}

// NewEach is like [Kind.NewEach], with the remedy and the severity that [Kinds] lists for c.
func (c Code) NewEach(texts ...string) []Problem {
	return c.kind().NewEach(texts...)
}

func (c Code) kind() Kind {
	for _, k := range kinds {
		if k.Code == c {
			return k
		}
	}
	return Kind{Code: c}
}
