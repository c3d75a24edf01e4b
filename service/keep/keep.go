// Package keep is the former name of package reconcile.
//
// Deprecated: Use github.com/blockhouse-san/blockhouse/service/reconcile.
package keep

import (
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/reconcile"
)

// Do is an alias of [reconcile.Do].
type Do = reconcile.Do

// Local is an alias of [reconcile.Local].
type Local = reconcile.Local

// Step is an alias of [reconcile.Step].
type Step = reconcile.Step

// View is an alias of [reconcile.View].
type View = reconcile.View

// These constants equal the actions in package reconcile.
const (
	Nothing = reconcile.Nothing
	Start   = reconcile.Start
	Stop    = reconcile.Stop
	Kill    = reconcile.Kill
	Reload  = reconcile.Reload
)

// Dependents calls [reconcile.Dependents].
func Dependents(v View, name string) []*service.Service {
	return reconcile.Dependents(v, name)
}

// Next calls [reconcile.Next].
func Next(v View, have map[string]*Local) []Step {
	return reconcile.Next(v, have)
}
