package attach

import (
	"context"

	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
)

// agreed returns an attachment that has no changes left for its record.
func agreed(att store.Attachment) store.Attachment {
	att.Base = movable.IdentityOf(att).Encode()
	return att
}

// baseOf returns the Base of a stored attachment. Release 0.7 stores no Base, but the record on the
// same disk has the same age as the attachment. Call baseOf before any other record can arrive.
func (v *Moves) baseOf(att store.Attachment) string {
	if att.Base != "" || !att.Movable() {
		return att.Base
	}
	return v.Directory.Get(att.ID).Encode()
}

// exchange copies the changes of an attachment to its record, and the changes of the record to the
// attachment. The record is ahead if this host was restored from a backup, or if a change on the
// workload's previous host has arrived late.
func (v *Moves) exchange(ctx context.Context, att store.Attachment, r movable.Record) error {
	local := movable.IdentityOf(att)
	merged := r.WithChanges(att.Base, local)
	errRecord := v.Directory.Revise(r, merged) // it takes effect even if the disk fails

	if att.Base != local.Encode() {
		att = agreed(att)
		v.m.PutSoon(att)
	}
	if errRecord != nil || merged.Equal(local) {
		return errRecord
	}

	next, err := merged.ApplyTo(att)
	if err != nil {
		return err
	}
	next.Health = att.Health

	_, err = v.m.change(ctx, att, true, func(c *change) error { return c.apply(ctx, agreed(next), nil) })
	return err
}

// predates reports whether an attachment comes from a backup that was made before its workload
// became movable.
func predates(att store.Attachment, r movable.Record) bool {
	return att.Keep && !att.Movable() && r.Live() && r.SameInterface(movable.IdentityOf(att))
}
