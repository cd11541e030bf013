//! Checks the rules that the compiler cannot: which crate may depend on which, what core may never touch, how files
//! begin and how long they grow, and which licences are allowed.

mod files;
mod licences;
mod paths;
mod walls;
