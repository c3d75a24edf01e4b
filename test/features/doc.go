// Package features tests routes, guards, schedules and placement on clusters whose control processes
// run inside the test. Tests that need signals, kernels or other releases belong in test/e2e.
package features
