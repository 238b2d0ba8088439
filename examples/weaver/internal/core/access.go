package core

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

// listText returns a list of access rules as package api has it.
func listText(l *allow.List) string {
	if l == nil {
		return ""
	}
	return l.String()
}

// listWarnings returns the warnings about a workload's lists.
func listWarnings(w node.Workload) (warnings []string) {
	for _, text := range w.AllowFrom.Warnings() {
		warnings = append(warnings, "allow-from: "+text)
	}
	for _, text := range w.AllowTo.Warnings() {
		warnings = append(warnings, "allow-to: "+text)
	}
	return warnings
}

// parseList parses a list of an api.AttachRequest. lift is true if the text asks to remove an existing list.
func parseList(name, text string) (list *allow.List, lift bool, err error) {
	if text == "" {
		return nil, false, nil
	}
	if list, err = allow.Parse(text); err != nil {
		return nil, false, fmt.Errorf("%s: %w", name, err)
	}
	return list, list == nil, nil
}

// attachWithLists attaches a workload with the access rules of an api.AttachRequest. A node.Request cannot lift a
// list, so that takes an update. The update comes last, because a request that fails must not open the workload.
func (a Attachments) attachWithLists(ctx context.Context, from, to string, r node.Request) (w node.Workload, err error) {
	var liftFrom, liftTo bool
	if r.AllowFrom, liftFrom, err = parseList("allow-from", from); err != nil {
		return w, err
	}
	if r.AllowTo, liftTo, err = parseList("allow-to", to); err != nil {
		return w, err
	}
	w, err = a.s.Node.Attach(ctx, r)
	if err != nil || !(liftFrom && w.AllowFrom != nil || liftTo && w.AllowTo != nil) {
		return w, err
	}
	err = a.s.Node.Update(ctx, w.ID, func(current *node.Workload) error {
		if liftFrom {
			current.AllowFrom = nil
		}
		if liftTo {
			current.AllowTo = nil
		}
		w.AllowFrom, w.AllowTo = current.AllowFrom, current.AllowTo
		return nil
	})
	return w, err
}
