// Package api defines the management API: the request and response types of /v1, the errors with
// their exit codes, and the client (see Call). The server's handlers are in node/feature.
// clusteradm prints these same types with -o json, and the web UI renders its pages from them.
//
// The package contains no cluster logic.
package api

// Version is the value of apiVersion in every JSON document.
const Version = "blockhouse/v1"
