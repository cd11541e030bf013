//! Checks the rules that the compiler cannot: which crate may depend on which, what core may never touch, how files
//! begin, how long they grow and how many import one another, and which licences are allowed.

mod circles;
mod files;
mod licences;
mod long_forms;
mod paths;
mod sentences;
mod walls;
