// Package demo runs a complete cluster on one machine as an ordinary user. The cluster has three
// nodes of three processes each, which listen on loopback addresses and keep their data under one
// directory. Every step is a command that a user could type, and it is printed before it runs.
//
// The directory holds all of the demo's state. demo.json records the chosen settings, and each node
// has a subdirectory. Processes are identified by their current entries in /proc, never by a stored
// PID alone, so an unrelated process is never killed.
package demo
