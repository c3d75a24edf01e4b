// Package layers checks that no package imports a package of a higher layer. ARCHITECTURE.md
// explains the layers.
package layers
