// Package web tests the web console in Chromium.
//
// The tests themselves are the scenarios in the directory scenarios, which use playwright-core and
// axe-core. A Go test starts a cluster or a fake control process, runs each scenario of one suite as
// a subtest, and handles the scenarios' requests to kill a node or to log in an initiator. A scenario
// that fails leaves a screenshot and the accessibility tree of each page in the test's artifacts.
package web
