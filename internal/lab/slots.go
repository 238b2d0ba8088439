package lab

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// LockGuests limits how many of this user's processes run guests at the same time. It blocks until
// a slot is free, and holds the slot until the caller closes the file. There is one more slot than
// there are CPUs, because guests are idle half of the time. With many more, concurrent guests would
// take longer than running them in sequence.
func LockGuests() (*os.File, error) {
	for {
		f, _, err := lockSlot("guest", runtime.NumCPU()+1)
		if !errors.Is(err, toolbox.ErrLocked) {
			return f, err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// lockSlot locks the first free slot out of n that this user's processes share. Closing the file
// releases the slot. lockSlot returns toolbox.ErrLocked if all slots are taken.
func lockSlot(kind string, n int) (f *os.File, slot int, err error) {
	for slot := range n {
		f, err := toolbox.Lock(fmt.Sprint(kind, "-", slot))
		if !errors.Is(err, toolbox.ErrLocked) {
			return f, slot, err
		}
	}
	return nil, 0, toolbox.ErrLocked
}
