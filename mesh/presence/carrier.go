package presence

import "github.com/overweave/overweave/mesh/peer"

// A Carrier holds a Tracker. Public configurations embed a Carrier under an unexported name, so that
// they can receive the Tracker without an exported field.
type Carrier struct{ tracker *Tracker }

func (c *Carrier) trackerCarrier() *Carrier { return c }

type carrying interface{ trackerCarrier() *Carrier }

// Use puts a Tracker into a configuration.
func Use(config carrying, t *Tracker) { config.trackerCarrier().tracker = t }

// TrackerOf returns the Tracker of a configuration, which is nil unless [Use] was called.
func TrackerOf(config carrying) *Tracker { return config.trackerCarrier().tracker }

// A PathReader summarizes the table of paths to a peer, without taking a lock. A vswitch.Switch embeds
// a PathReader under an unexported name, so that it needs no exported method.
type PathReader func(peer.Name) Paths

func (r PathReader) pathReader() PathReader { return r }

// PathsOf returns the PathReader of an *vswitch.Switch.
func PathsOf(s interface{ pathReader() PathReader }) PathReader { return s.pathReader() }
