// Package hold is the former name of package supervisor.
//
// Deprecated: Use github.com/blockhouse-san/blockhouse/service/supervisor.
package hold

import (
	"context"
	"syscall"

	"github.com/blockhouse-san/blockhouse/service/supervisor"
)

// Family is an alias of [supervisor.Family].
type Family = supervisor.Family

// Holder is an alias of [supervisor.Holder].
type Holder = supervisor.Holder

// Result is an alias of [supervisor.Result].
type Result = supervisor.Result

// Server is an alias of [supervisor.Server].
type Server = supervisor.Server

// These variables equal the variables in package supervisor.
var (
	Cgroups = supervisor.Cgroups
	ErrLost = supervisor.ErrLost
)

// Hiding calls [supervisor.Hiding].
func Hiding(env, secrets []string) []string {
	return supervisor.Hiding(env, secrets)
}

// LeasePath calls [supervisor.LeasePath].
func LeasePath(dir string) string {
	return supervisor.LeasePath(dir)
}

// Run calls [supervisor.Run].
func Run(ctx context.Context, dir string, incarnation uint64) error {
	return supervisor.Run(ctx, dir, incarnation)
}

// StartFamily calls [supervisor.StartFamily].
func StartFamily(path string, argv []string, attr *syscall.ProcAttr) (*Family, error) {
	return supervisor.StartFamily(path, argv, attr)
}
