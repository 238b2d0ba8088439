package lists

import (
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
)

// Log receives the denied packets of a [Gate] or a [Filter] from the kernel.
type Log struct{ log *nftacl.Log }

// OpenLog opens the log. Only one process can have it open. The error wraps EPERM if another
// process has it open or the caller lacks privileges.
func OpenLog(c Config) (*Log, error) {
	c = c.withDefaults()
	log, err := nftacl.OpenLog(c.LogGroup, c.NetNS)
	if err != nil {
		return nil, err
	}
	return &Log{log}, nil
}

// Read waits for the next denied packet. After Close it returns an error that wraps [os.ErrClosed].
func (l *Log) Read() (acl.Denial, error) { return l.log.Read() }

// Lost returns how often the kernel has dropped messages because they were not read in time.
func (l *Log) Lost() uint64 { return l.log.Lost() }

// Close closes the log. It may be called while Read waits.
func (l *Log) Close() error { return l.log.Close() }
