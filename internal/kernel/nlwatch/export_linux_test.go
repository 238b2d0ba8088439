package nlwatch

// SetBuffer lets tests overflow the socket quickly.
func (w *Watcher) SetBuffer(size int) error { return w.conn.SetReadBuffer(size) }
