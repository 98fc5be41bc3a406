//! The files that both the web console and the reports of `trefoil bench` embed.

/// The chart library uPlot, unmodified.
pub const UPLOT: &str = include_str!("uplot/uPlot.iife.min.js");

/// The licence that must accompany [`UPLOT`].
pub const UPLOT_LICENCE: &str = include_str!("uplot/LICENSE");

/// The style sheet of the charts.
pub const STYLE: &str = include_str!("charts.css");
