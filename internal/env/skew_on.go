//go:build mutations

package env

import (
	"os"
	"time"
)

// skew returns the offset by which a test shifts the wall clock of one node, which Linux namespaces
// cannot do. The offset is a Go duration in the file that BLOCKHOUSE_WALL names.
func skew() time.Duration {
	name := os.Getenv("BLOCKHOUSE_WALL")
	if name == "" {
		return 0
	}
	b, _ := os.ReadFile(name)
	d, _ := time.ParseDuration(string(b))
	return d
}
