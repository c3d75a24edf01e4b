// Package tutorial tests docs/manual/coming-from-tgt-and-cman.md. It runs each command of the page
// verbatim against a cluster of real processes and compares the output with the page.
package tutorial
