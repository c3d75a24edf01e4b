// Package compat checks that scripts and files written for a release keep working. Its test
// compares the JSON fields, routes, commands, flags, configuration keys and metric names of this
// tree with the records of the releases in testdata. Additions pass, and removals fail.
//
// docs/releasing.md explains how to record a release. tools/api/check covers the Go API.
package compat
