package conntrack

import "time"

// ExpireDeadline has the effect of a pause that is longer than the timeout of the previous lookup.
func (f *Finder) ExpireDeadline() error { return f.conn.SetDeadline(time.Unix(1, 0)) }
