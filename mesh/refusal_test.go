package mesh

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/admit"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/meshtest"
)

// logBuffer is a log that can be read while it is written.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) count(s string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.text.String(), s)
}

// TestRefusalsAreLogged: a peer with another password tries again and again. Both ends log that once an hour.
func TestRefusalsAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(0)
		var logs [2]logBuffer
		var routers []*running
		for i, password := range []string{"one", "two"} {
			c := inMemory(n, i+1, 1)
			c.Password, c.Log = []byte(password), slog.New(slog.NewTextHandler(&logs[i], nil))
			routers = append(routers, start(t, c))
			synctest.Wait() // the first one listens before the other dials
		}
		for _, tt := range []struct {
			wait   time.Duration
			logged int
		}{{0, 1}, {admit.RefusalInterval - time.Minute, 1}, {time.Minute + 2*dial.RetryMax, 2}} {
			time.Sleep(tt.wait)
			synctest.Wait()
			for i := range logs {
				require.Equal(t, tt.logged, logs[i].count(`level=INFO msg="peer refused"`), i)
			}
		}
		for _, r := range routers {
			r.stop()
		}
	})
}
