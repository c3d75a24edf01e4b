package features

import (
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		cluster.Clean()
		os.Exit(code)
	}))
}
