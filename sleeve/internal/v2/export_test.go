package v2

import "time"

// RekeyVolume is the number of datagrams after which an epoch ends.
const RekeyVolume = rekeyVolume

// NextEpoch begins the next epoch of what the link sends.
func (l *Link) NextEpoch() {
	l.Mu.Lock()
	defer l.Mu.Unlock()
	_ = l.epochs.rekey()
}

// SendEpoch returns the epoch that the link sends in.
func (l *Link) SendEpoch() uint64 { return l.epochs.send.Load().epoch }

// ReceiveEpoch returns the newest epoch that the link has received from.
func (l *Link) ReceiveEpoch() uint64 { return l.epochs.receive.Load()[1].epoch }

// SkipNumbers counts datagrams that are not sent.
func (l *Link) SkipNumbers(n uint64) { l.epochs.send.Load().next.Add(n) }

// Ping has the link ping its remote now.
func (l *Link) Ping() { l.input(func(m *machine, now time.Time) { m.ping = now }) }
