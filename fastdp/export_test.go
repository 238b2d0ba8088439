package fastdp

// Reflectors returns the number of peers whose echo frames the datapath reflects.
func (d *Datapath) Reflectors() int { return len(d.translator.Retained.Load().Reflectors) }
