// Package gray runs a generated matrix of single faults against clusters of real processes. Each link,
// switch, port, process and disk fails completely or partly while a host verifies its I/O.
// test/gray/README.md describes the matrix and how to run parts of it.
package gray
