// Package layers checks that no package imports a package of a higher layer, and that no public
// package is added. ARCHITECTURE.md explains the layers.
package layers
