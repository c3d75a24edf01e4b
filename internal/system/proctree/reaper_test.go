package proctree_test

import _ "github.com/blockhouse-san/blockhouse/internal/testkit/testreaper" // the tests start processes
