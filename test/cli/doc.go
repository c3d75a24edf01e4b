// Package cli tests the commands as users run them. Each file under testdata/script and
// testdata/system is a txtar script (github.com/rogpeppe/go-internal/testscript) that runs the real
// binaries against a real clusterd.
package cli
