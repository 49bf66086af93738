//! The cache with other programs.

mod region;
