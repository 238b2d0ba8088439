package overlay

// RekeyedLink is a Link that can replace its keys without losing frames.
type RekeyedLink interface {
	Link
	// Rekey is called at both ends when the mesh connection has changed to a new key, which happens only
	// between peers that both support it. The link should replace its keys with keys that depend on a
	// fresh secret, and send that secret with Params.SendControl. Rekey does not block.
	Rekey()
}

// Rekey asks the bundle's links to replace their keys; see [RekeyedLink].
func (b *Bundle) Rekey() {
	for i := range b.members {
		if link, ok := b.live(i).(RekeyedLink); ok {
			link.Rekey()
		}
	}
}
