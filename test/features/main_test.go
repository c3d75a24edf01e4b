package features

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/test/e2e/cluster/inprocess"
)

func TestMain(m *testing.M) { inprocess.Main(m) }
