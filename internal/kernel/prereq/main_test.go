package prereq_test

import (
	"testing"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestMain lets the probes create network namespaces without root.
func TestMain(m *testing.M) { labtest.Main(m) }
