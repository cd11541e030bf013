//! The contract of an executor, for native processes and for containers of Docker and of rootful and rootless Podman.
//! One suite sends the requests that a node sends, and checks the results on the host and in the engine.

mod bed;
pub mod engines;
mod exec;
mod faults;
mod life;
mod limits;
mod output;
mod pulls;
mod refusals;
mod stacks;

use bed::Bed;
use engines::{Engine, Kind};

/// Generates one test for each listed kind of executor and point of the contract.
macro_rules! contract {
    ($($kind:ident $module:ident: $($part:ident::$point:ident)+;)+) => {
        $(mod $module {
            $(#[tokio::test]
            async fn $point() {
                super::$part::$point(super::Kind::$kind).await;
            })+
        })+
    };
}

contract! {
    Process process:
        exec::a_command_has_its_streams_and_ends_with_its_caller_or_instance
        life::one_starts_knows_who_it_is_and_stops
        life::ends_are_told_apart
        life::timed_one_that_ignores_the_signal_is_killed_after_its_grace
        life::it_outlives_the_node_and_the_guard
        life::checks_are_asked_inside
        output::it_is_read_by_its_end_and_followed
        limits::timed_a_quarter_of_a_core_is_a_quarter
        limits::its_use_is_seen;
    Docker docker:
        exec::a_slow_caller_gets_the_end_of_the_output
        exec::a_command_has_its_streams_and_ends_with_its_caller_or_instance
        stacks::a_volume_is_filled_from_the_image_once_and_can_be_shared
        stacks::a_volume_of_the_image_outlives_its_container_if_asked_to
        stacks::a_group_has_a_network_with_its_names_while_it_runs
        stacks::the_options_of_compose_take_effect
        stacks::an_external_volume_is_never_created_and_a_labeled_mount_is_accepted
        life::one_starts_knows_who_it_is_and_stops
        life::its_state_stays_with_the_owners_that_it_gave_it
        life::ends_are_told_apart
        life::timed_one_that_ignores_the_signal_is_killed_after_its_grace
        life::it_outlives_the_node_and_the_guard
        life::checks_are_asked_inside
        life::programs_run_inside_leave_nothing
        life::strays_are_taken_away
        life::the_engine_has_exactly_what_the_description_says
        life::the_check_of_an_image_counts_where_there_is_no_other
        life::an_image_says_by_which_signal_it_is_stopped
        output::it_is_read_by_its_end_and_followed
        limits::one_that_takes_too_much_memory_is_told_so
        limits::timed_a_quarter_of_a_core_is_a_quarter
        limits::its_use_is_seen
        refusals::each_names_its_field_and_leaves_nothing
        pulls::it_is_pulled_with_the_login_of_its_repository;
    Podman podman:
        exec::a_slow_caller_gets_the_end_of_the_output
        exec::a_command_has_its_streams_and_ends_with_its_caller_or_instance
        stacks::a_volume_is_filled_from_the_image_once_and_can_be_shared
        stacks::a_volume_of_the_image_outlives_its_container_if_asked_to
        stacks::a_group_has_a_network_with_its_names_while_it_runs
        stacks::the_options_of_compose_take_effect
        stacks::an_external_volume_is_never_created_and_a_labeled_mount_is_accepted
        life::one_starts_knows_who_it_is_and_stops
        life::its_state_stays_with_the_owners_that_it_gave_it
        life::ends_are_told_apart
        life::timed_one_that_ignores_the_signal_is_killed_after_its_grace
        life::it_outlives_the_node_and_the_guard
        life::checks_are_asked_inside
        life::programs_run_inside_leave_nothing
        life::strays_are_taken_away
        life::the_engine_has_exactly_what_the_description_says
        output::it_is_read_by_its_end_and_followed
        limits::one_that_takes_too_much_memory_is_told_so
        limits::timed_a_quarter_of_a_core_is_a_quarter
        limits::its_use_is_seen
        refusals::each_names_its_field_and_leaves_nothing
        pulls::it_is_pulled_with_the_login_of_its_repository;
    Rootless rootless:
        faults::one_that_dies_with_its_monitor_is_dead
        exec::a_command_has_its_streams_and_ends_with_its_caller_or_instance
        stacks::a_volume_is_filled_from_the_image_once_and_can_be_shared
        stacks::a_volume_of_the_image_outlives_its_container_if_asked_to
        life::one_starts_knows_who_it_is_and_stops
        life::its_state_stays_with_the_owners_that_it_gave_it
        life::ends_are_told_apart
        life::timed_one_that_ignores_the_signal_is_killed_after_its_grace
        life::it_outlives_the_node_and_the_guard
        life::checks_are_asked_inside
        life::programs_run_inside_leave_nothing
        life::strays_are_taken_away
        output::it_is_read_by_its_end_and_followed
        limits::one_that_takes_too_much_memory_is_told_so
        limits::timed_a_quarter_of_a_core_is_a_quarter
        limits::what_is_not_kept_is_named
        limits::its_use_is_seen
        refusals::each_names_its_field_and_leaves_nothing;
}
