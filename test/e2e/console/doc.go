// Package console tests the server side of the web console on real clusters, with an HTTP client in
// the place of a browser.
package console
