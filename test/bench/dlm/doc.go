// Package dlm benchmarks cluster locks against etcd's locks in the same run, with three members of
// each on this machine. It is a benchmark, not a test, and `make bench-dlm` runs it.
package dlm
