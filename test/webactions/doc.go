// Package webactions tests that each action of the web console sends the same requests as the
// clusteradm command that the console shows for it. The cases are in testdata/cases.ts. It also
// tests the console's forms and its stream client, which need no browser.
package webactions
