package machine

import "github.com/overweave/overweave/internal/base/bootid"

// BootID returns a text that changes whenever the machine boots, or "" if a sandbox hides it.
func (m *Machine) BootID() string { return bootid.Read(m.Root) }
