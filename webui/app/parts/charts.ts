// The part with the chart library.

export { default as UPlot } from "uplot";
