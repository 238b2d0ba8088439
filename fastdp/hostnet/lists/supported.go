package lists

import (
	"errors"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// checkSupported refuses the parts of an update that only the tables of a node's access rules
// implement. Our tables would ignore some of those parts, and fail on the others.
func checkSupported(u acl.Update) error {
	refuses := func(s acl.Subject) bool { return s.Refuse }
	if slices.ContainsFunc(u.AddedSubjects, refuses) {
		return fmt.Errorf("apply a subject with Refuse: %w", errors.ErrUnsupported)
	}

	hasFixedClass := func(e acl.Entry) bool { return e.Class == acl.InternetClass || e.Class == acl.HostClass }
	if u.Internet != nil || slices.ContainsFunc(u.AddedEntries, hasFixedClass) {
		return fmt.Errorf("apply rules for InternetClass or HostClass: %w", errors.ErrUnsupported)
	}
	return nil
}
