package driveropt

// MulticastStore is the part of plugin.Options that every store has. It holds only whether the
// multicast option of a network is on.
type MulticastStore interface {
	Multicast(network string) bool
	SetMulticast(network string, on bool) error
}

// Store is the optional part of plugin.Options, which holds all options of a network.
type Store interface {
	Options(network string) (o Options, known bool)
	SetOptions(network string, o Options) error
}

// Load returns the options of a network. If only its multicast option is stored, the user may have
// turned that option off, so the default does not apply.
func Load(s MulticastStore, network string) Options {
	if all, ok := s.(Store); ok {
		if o, known := all.Options(network); known {
			return o
		}
	}
	if s.Multicast(network) {
		return Options{Multicast: MulticastOn}
	}
	return Options{Multicast: MulticastOff}
}

// Save stores the options of a network. It always stores the multicast option separately too, because
// earlier releases read only that record.
func Save(s MulticastStore, network string, o Options) error {
	err := s.SetMulticast(network, o.Multicast == MulticastOn)
	if all, ok := s.(Store); ok && err == nil {
		return all.SetOptions(network, o)
	}
	return err
}
