package record_test

import (
	"testing"

	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/record/recordtest"
)

func TestMemStore(t *testing.T) {
	store := new(record.MemStore)
	recordtest.TestStore(t, func() record.Store { return store })
}
