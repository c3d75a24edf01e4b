// Package smoke holds the one test of the unit tier that starts a real cluster. It gives a
// plain `go test ./...` evidence that the product does its main job. The failure scenarios
// are in test/failover, which needs network namespaces.
package smoke
